//! A randomized search for violations of strict serializability. The workload covers point reads,
//! scans, inserts, deletes, locking reads, savepoints, intents, canceled and abandoned
//! transactions, historical reads and garbage collection.
//!
//! Clients use a gateway on the leaseholder's node, on another node, or both. Messages between the
//! nodes are lost, delayed and duplicated. Injected bugs, such as disabling refresh, the timestamp
//! cache or validation, show that the search can find anomalies.
//!
//! Set `CAIRN_SEEDS=5000` to search more seeds than the default, and `CAIRN_FIRST_SEED` to start at
//! another seed.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::{Rng, Runtime};
use cairn_txn::{CancelToken, Db, DbConfig, TestingKnobs};

use super::client::{self, Client, HistoryLog, WorkloadConfig, assert_nothing_is_left, check_history, seeds};
use super::history::{self, Violation};
use super::support::{Executor, SeededRng, TestRuntime, World};

const CLIENTS: u64 = 5;

/// The location of the clients' gateways.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Placement {
    /// On the leaseholder's node.
    Local,
    /// On another node.
    Remote,
    /// On both nodes.
    Mixed,
}

/// Runs one seed and returns the number of committed transactions.
fn run(seed: u64, placement: Placement, faults: TestingKnobs) -> Result<usize, Violation> {
    let world = World::new(seed);
    let rng = SeededRng::new(seed ^ 0x5eed);
    let workload = Arc::new(WorkloadConfig::random(&rng));
    let WorkloadConfig { max_buffer_bytes, max_locks, .. } = *workload;
    // Without a lag, other transactions, especially remote ones, rarely run between a commit and
    // the end of its intent resolution.
    let resolve_lag_micros = if seed.is_multiple_of(4) { 2_000 } else { 0 };
    let config = DbConfig {
        max_buffer_bytes,
        max_locks,
        resolve_lag_micros,
        // The workload has few keys, so cache even the shortest tombstone spans.
        tombstone_span_min_keys: 1,
        tombstone_span_lag_micros: 0,
        faults,
        ..DbConfig::default()
    };
    let db = world.open(config.clone());
    let remote = (placement != Placement::Local).then(|| {
        let world = world.clone();
        let executor = Arc::clone(&world.executor);
        executor.run(async move { world.open_gateway(2, config).await })
    });
    world.rpc.set_fault_percent(workload.rpc_fault_percent);
    let log = Arc::new(HistoryLog::default());
    let runtime = Arc::new(TestRuntime(Arc::clone(&world.executor)));
    let clients: Vec<Client> = (0..CLIENTS)
        .map(|number| Client {
            db: match &remote {
                Some(remote) if placement == Placement::Remote || number % 2 == 0 => Arc::clone(remote),
                _ => Arc::clone(&db),
            },
            rng: Arc::new(SeededRng::new(rng.next_u64())),
            runtime: Arc::clone(&runtime) as Arc<dyn Runtime>,
            log: Arc::clone(&log),
            workload: Arc::clone(&workload),
            tolerates_failures: false,
        })
        .collect();
    let splits = rng.below(2) == 0;
    if splits {
        let (db, middle) = (Arc::clone(&db), client::key(client::ROWS / 2));
        world.executor.run(async move { db.split(&middle).await }).expect("split succeeds");
    }
    if splits {
        let (db, runtime) = (Arc::clone(&db), Arc::clone(&runtime));
        let rng = SeededRng::new(rng.next_u64());
        let split = async move {
            for _ in 0..4 {
                runtime.sleep(Duration::from_micros(rng.below(3_000))).await;
                db.split(&client::key(rng.below(client::ROWS.into()) as u32)).await.expect("split succeeds");
            }
        };
        TestRuntime(Arc::clone(&world.executor)).spawn("splits", Box::pin(split));
    }
    // Run garbage collection from either node.
    let collector = remote.as_ref().filter(|_| rng.below(2) == 0).unwrap_or(&db);
    world.executor.run(drive(clients, Arc::clone(&world.executor), Arc::clone(collector), workload.runs_gc));
    assert_nothing_is_left(&*world.engine, &db);
    check_history(&log, &*world.engine, workload.runs_gc)
}

async fn drive(clients: Vec<Client>, executor: Arc<Executor>, db: Arc<Db>, collects: bool) {
    let runtime = TestRuntime(executor);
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
    // Let the cleanup of abandoned transactions finish.
    runtime.sleep(Duration::from_secs(5)).await;
}

fn run_seeds(placement: Placement, default_seeds: u64) {
    let mut committed = 0;
    let seeds = seeds(default_seeds);
    for seed in seeds.clone() {
        let result = catch_unwind(AssertUnwindSafe(|| run(seed, placement, TestingKnobs::default())));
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
    run_seeds(Placement::Local, 400);
}

#[test]
#[ignore = "long"]
fn remote_transactions_are_strictly_serializable() {
    run_seeds(Placement::Remote, 300);
}

#[test]
#[ignore = "long"]
fn mixed_local_and_remote_transactions_are_strictly_serializable() {
    run_seeds(Placement::Mixed, 300);
}

/// The number of seeds within which an injected bug must be detected.
const MAX_DETECTION_SEEDS: u64 = 1_000;

/// The kind of failure that counts as detecting an injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Symptom {
    /// A dependency cycle or a stale read.
    Cycle,
    /// Additionally, a read that no serial order explains, or a panic.
    Any,
}

/// Asserts that three seeds expose the injected bug. The rarest bug shows in about 1% of seeds.
fn assert_detected(placements: &[Placement], symptom: Symptom, faults: TestingKnobs) {
    for placement in placements {
        let mut detections = 0;
        let last_seed = (1..=MAX_DETECTION_SEEDS).find(|seed| {
            let detected = match catch_unwind(AssertUnwindSafe(|| run(*seed, *placement, faults))) {
                Ok(Ok(_)) => false,
                Ok(Err(Violation::Cycle(_) | Violation::Stale(_))) => true,
                Ok(Err(Violation::Read(_))) | Err(_) => symptom == Symptom::Any,
            };
            detections += u32::from(detected);
            detections == 3
        });
        println!("{placement:?}: detected {detections} times, the last in seed {last_seed:?}");
        assert!(
            last_seed.is_some(),
            "{placement:?}: detected {detections} times in {MAX_DETECTION_SEEDS} seeds"
        );
    }
}

const ALL_PLACEMENTS: &[Placement] = &[Placement::Local, Placement::Remote, Placement::Mixed];

#[test]
fn detects_missing_refresh() {
    assert_detected(
        ALL_PLACEMENTS,
        Symptom::Cycle,
        TestingKnobs { no_refresh: true, ..TestingKnobs::default() },
    );
}

#[test]
fn detects_forgotten_last_writes() {
    assert_detected(
        ALL_PLACEMENTS,
        Symptom::Cycle,
        TestingKnobs { forget_writes: true, ..TestingKnobs::default() },
    );
}

#[test]
fn detects_missing_timestamp_cache() {
    assert_detected(
        ALL_PLACEMENTS,
        Symptom::Cycle,
        TestingKnobs { no_timestamp_cache: true, ..TestingKnobs::default() },
    );
}

#[test]
fn detects_missing_write_validation() {
    assert_detected(
        ALL_PLACEMENTS,
        Symptom::Cycle,
        TestingKnobs { no_validation: true, ..TestingKnobs::default() },
    );
}

#[test]
fn detects_ignored_unresolved_intents() {
    assert_detected(
        ALL_PLACEMENTS,
        Symptom::Any,
        TestingKnobs { ignore_unresolved_intents: true, ..TestingKnobs::default() },
    );
}

#[test]
fn detects_stale_tombstone_span_cache() {
    assert_detected(
        ALL_PLACEMENTS,
        Symptom::Any,
        TestingKnobs { stale_tombstone_cache: true, ..TestingKnobs::default() },
    );
}

#[test]
fn detects_partial_multi_range_commits() {
    assert_detected(
        &[Placement::Local],
        Symptom::Any,
        TestingKnobs { partial_commits: true, ..TestingKnobs::default() },
    );
}

#[test]
fn detects_reads_forgotten_at_a_split() {
    assert_detected(
        &[Placement::Local],
        Symptom::Cycle,
        TestingKnobs { forget_reads_at_split: true, ..TestingKnobs::default() },
    );
}

#[test]
#[ignore = "long"]
fn detects_reads_forgotten_at_lock_release() {
    assert_detected(
        ALL_PLACEMENTS,
        Symptom::Cycle,
        TestingKnobs { forget_released: true, ..TestingKnobs::default() },
    );
}

/// Tests the history checker. The writer's node died before it could respond, so the writer comes
/// last in the history.
#[test]
fn reader_may_commit_at_but_not_before_the_version_it_read() {
    use history::{CommittedTxn, Contents, Event, Predicate};
    let write = |row, version| Event::Write { row, contents: Some(Contents { version, attribute: 0 }) };
    let at =
        |commit_ts, events| CommittedTxn { name: String::new(), began: 0, ended: None, commit_ts, events };
    let read = Event::Read { row: 1, predicate: Predicate::Exists, found: Some(1) };
    for (commit_ts, is_valid) in [(7, true), (6, false)] {
        let both = [at(commit_ts, vec![read.clone(), write(2, 2)]), at(7, vec![write(1, 1)])];
        assert_eq!(history::check(&Default::default(), &both).is_ok(), is_valid, "at {commit_ts}");
    }
}
