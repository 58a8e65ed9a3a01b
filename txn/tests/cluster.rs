//! Simulation tests of transactions on three nodes, with one shard or several. Transactions run
//! through every gateway while leases move, nodes crash and the network fails.
//!
//! This file has the failover tests and the randomized serializability test. The modules in
//! `cluster/` cover specific scenarios.
//!
//! Set `CAIRN_SEEDS=500` to search more seeds than the default, and `CAIRN_FIRST_SEED` to start at
//! another seed.

mod auto_split_merge;
mod buckets;
mod catalog;
mod change_feed;
mod costs;
mod failover;
mod moves;
#[path = "support/cluster.rs"]
mod nodes;
mod partial_replication;
mod ranges;
mod read_leases;
mod scope;
mod shard_changes;
mod shards;
mod votes;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::{Clock, Rng};
use cairn_kv::sim::{Link, SimRng};
use cairn_txn::{CancelToken, Db, DbConfig, TestingKnobs, TxnError, TxnOptions};
use nodes::{Cluster, MAX_CLOCK_SKEW_MICROS, NODES, id, is_retryable};
use parking_lot::Mutex;

use super::client::{self, Client, HistoryLog, WorkloadConfig, assert_nothing_is_left, check_history, seeds};
use super::history::Violation;
use super::support::SeededRng;

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Makes a lease transfer lose the lock table, as a failure does, but without its delay.
fn without_handovers(config: DbConfig) -> DbConfig {
    DbConfig { faults: TestingKnobs { lose_handovers: true, ..config.faults }, ..config }
}

async fn get(db: &Arc<Db>, key: &str) -> Result<Option<Bytes>, TxnError> {
    db.begin(TxnOptions::default()).get(key.as_bytes()).await
}

async fn put(db: &Arc<Db>, key: &str, value: &str) -> Result<(), TxnError> {
    let mut txn = db.begin(TxnOptions::default());
    txn.get_for_update(key.as_bytes()).await?;
    txn.put(bytes(key), bytes(value)).await?;
    txn.commit().await.map(|_| ())
}

async fn put_with_retry(db: &Arc<Db>, key: &str, value: &str) -> Result<(), TxnError> {
    loop {
        let outcome = put(db, key, value).await;
        if !is_retryable(&outcome) {
            return outcome;
        }
    }
}

#[test]
fn every_gateway_sees_writes_of_every_other() {
    for seed in 0..10 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            for node in 0..NODES {
                cluster.set_clock_offset(
                    node,
                    SimRng::stream(seed, &format!("off {node}")).below(MAX_CLOCK_SKEW_MICROS),
                );
            }
            cluster.start_all().await;
            for round in 0..30 {
                let (writer, reader) = (round % NODES, (round / NODES + round) % NODES);
                let (db, value) = (cluster.db(writer).expect("node is running"), round.to_string());
                let written = cluster.run_on(writer, async move { put(&db, "a", &value).await }).await;
                written.expect("node is running").expect("written");
                let db = cluster.db(reader).expect("node is running");
                let found = cluster.run_on(reader, async move { get(&db, "a").await }).await;
                let expected = Some(bytes(&round.to_string()));
                assert_eq!(found.expect("node is running").expect("read"), expected, "seed {seed}");
            }
        });
    }
}

/// The results of an open-loop workload.
#[derive(Default)]
struct WorkloadResults {
    /// The acknowledgement time of each commit, in milliseconds.
    commits: Vec<u64>,
    failures: Vec<TxnError>,
}

/// Starts a transaction on `node` every 4 ms for `ms`, without waiting for earlier ones. Runs
/// `event` concurrently.
async fn open_loop(
    cluster: &Cluster,
    node: usize,
    ms: u64,
    event: impl Future<Output = ()>,
) -> WorkloadResults {
    let results = Arc::new(Mutex::new(WorkloadResults::default()));
    let clients = async {
        let end = cluster.now_ms() + ms;
        let mut number = 0;
        while cluster.now_ms() < end {
            cluster.sleep_ms(4).await;
            number += 1;
            let (db, results, key) =
                (cluster.db(node).expect("node is running"), Arc::clone(&results), number % 5);
            let clock = Arc::clone(&cluster.outside.clock);
            cluster.spawn(node, async move {
                let outcome = put_with_retry(&db, &format!("k{key}"), "1").await;
                let mut results = results.lock();
                match outcome {
                    Ok(()) => results.commits.push(clock.monotonic_nanos() / 1_000_000),
                    Err(error) => results.failures.push(error),
                }
            });
        }
        // Let all transactions finish.
        cluster.sleep_ms(2_000).await;
    };
    futures_util::join!(clients, event);
    std::mem::take(&mut results.lock())
}

/// Returns the longest interval between two commits, in milliseconds.
fn longest_commit_gap(results: &WorkloadResults) -> u64 {
    results.commits.windows(2).map(|pair| pair[1] - pair[0]).max().expect("there are commits")
}

/// Kills or isolates the leaseholder. Returns the longest interval without a commit on another
/// node, over all seeds.
fn measure_outage(is_killed: bool) -> u64 {
    let mut longest = 0;
    for seed in seeds(15) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.start_all().await;
            // Vary the time relative to the heartbeat interval.
            cluster.sleep_ms(300 + seed * 37 % 100).await;
            let kill = async {
                cluster.sleep_ms(500).await;
                if is_killed {
                    cluster.crash(leader);
                } else {
                    cluster.isolate(leader);
                }
            };
            let results = open_loop(&cluster, (leader + 1) % NODES, 2_000, kill).await;
            assert!(results.failures.is_empty(), "seed {seed}: {:?}", results.failures);
            println!("seed {seed}: {} ms", longest_commit_gap(&results));
            longest = longest.max(longest_commit_gap(&results));
        });
    }
    longest
}

#[test]
fn waiting_request_completes_as_soon_as_there_is_a_leaseholder() {
    for seed in 0..6 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let (node, other) = ((leader + 1) % NODES, (leader + 2) % NODES);
            cluster.sleep_ms(300).await;
            cluster.crash(leader);
            cluster.crash(other);
            let served = async {
                // Wait until the gateway's retry backoff has reached its maximum.
                cluster.sleep_ms(4_000).await;
                cluster.start(other).await;
                cluster.wait_for_leader(3_000).await;
                cluster.now_ms()
            };
            let responded = async {
                let db = cluster.db(node).expect("node is running");
                let written = cluster.run_on(node, async move { put_with_retry(&db, "a", "1").await }).await;
                written.expect("node is running").expect("written");
                cluster.now_ms()
            };
            let (served, responded) = futures_util::join!(served, responded);
            assert!(responded < served + 35, "seed {seed}: served at {served} ms, answered at {responded}");
        });
    }
}

#[test]
fn a_killed_leaseholder_is_replaced_within_a_second() {
    let longest = measure_outage(true);
    assert!(longest < 1_000, "for {longest} ms nothing was committed");
}

#[test]
fn request_right_after_an_election_does_not_wait_for_the_dead_node() {
    for seed in 0..4 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let (one, other) = ((leader + 1) % NODES, (leader + 2) % NODES);
            // Slow the link so that the lease is acquired some time after the election.
            let slow = Link { delay_nanos: (5_000_000, 6_000_000), ..Link::default() };
            cluster.network.set_link(id(one), id(other), slow);
            cluster.network.set_link(id(other), id(one), slow);
            cluster.sleep_ms(1_000).await;
            cluster.crash(leader);
            let killed = cluster.now_ms();
            let follows = |(node, next): &(usize, usize)| {
                let db = cluster.db(*node).expect("node is running");
                db.store().leaseholder_hint(cairn_raft::store::FIRST_SHARD) == Some(id(*next))
            };
            let node = loop {
                if let Some((node, _)) = [(one, other), (other, one)].into_iter().find(follows) {
                    break node;
                }
                assert!(cluster.now_ms() < killed + 3_000, "seed {seed}: no leader was elected");
                cluster.sleep_ms(1).await;
            };
            let (db, start_ms) = (cluster.db(node).expect("node is running"), cluster.now_ms());
            let written = cluster.run_on(node, async move { put_with_retry(&db, "a", "1").await }).await;
            written.expect("node is running").expect("written");
            let elapsed = cluster.now_ms() - start_ms;
            assert!(elapsed < 300, "seed {seed}: {elapsed} ms");
        });
    }
}

#[test]
#[ignore = "long"]
fn isolated_leaseholder_is_replaced_within_a_second() {
    let longest = measure_outage(false);
    assert!(longest < 1_000, "for {longest} ms nothing was committed");
}

#[test]
fn incoming_leaseholder_holds_requests_until_it_serves() {
    use cairn_raft::store::FIRST_SHARD;
    use cairn_txn::rpc::Request;
    use prost::Message;

    let cluster = Cluster::new(0, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let next = (leader + 1) % NODES;
        cluster.sleep_ms(1_000).await;
        // The new leaseholder will wait for this node's gateway during lock recovery.
        cluster.crash((leader + 2) % NODES);
        assert!(cluster.transfer_lease(leader, next).await);
        let (db, transferred_ms) = (cluster.db(next).expect("node is running"), cluster.now_ms());
        while db.store().leaseholder_hint(FIRST_SHARD) != Some(id(next)) {
            assert!(cluster.now_ms() < transferred_ms + 1_000, "the transfer target was not elected");
            cluster.sleep_ms(1).await;
        }
        assert!(!db.has_lease());
        let request = Bytes::from(Request { shard_id: FIRST_SHARD, ..Request::default() }.encode_to_vec());
        let serve_request = async move {
            db.serve(request).await;
            db.has_lease()
        };
        assert_eq!(cluster.run_on(next, serve_request).await, Some(true));
        let elapsed = cluster.now_ms() - transferred_ms;
        assert!(elapsed < 150, "{elapsed} ms");
    });
}

#[test]
fn lease_transfer_takes_at_most_100_ms() {
    let mut longest = 0;
    for seed in seeds(20) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.start_all().await;
            cluster.sleep_ms(1_000).await;
            // Depending on the seed, the client is on the old leaseholder, the new one or the third
            // node.
            let (node, to) = (seed as usize % NODES, (leader + 1) % NODES);
            let transfer = async {
                cluster.sleep_ms(200).await;
                assert!(cluster.transfer_lease(leader, to).await);
            };
            let results = open_loop(&cluster, node, 600, transfer).await;
            assert!(results.failures.is_empty(), "seed {seed}: {:?}", results.failures);
            println!("seed {seed}: {} ms", longest_commit_gap(&results));
            longest = longest.max(longest_commit_gap(&results));
            assert_eq!(cluster.wait_for_leader(1).await, to);
        });
    }
    assert!(longest <= 100, "for {longest} ms nothing was committed");
}

/// Runs clients on every node under random faults for 4 s of simulated time, then checks the
/// history. With `multi_shard`, the rows are spread over several shards.
///
/// Returns the number of committed transactions and the number resumed after a lease change. The
/// latter omits those counted by nodes that crashed afterwards.
fn run_nemesis(seed: u64, faults: TestingKnobs, multi_shard: bool) -> Result<(usize, u64), Violation> {
    run_nemesis_with(seed, faults, multi_shard, async |_| {})
}

/// Like [`run_nemesis`], but also runs `between` before each fault.
fn run_nemesis_with(
    seed: u64,
    faults: TestingKnobs,
    multi_shard: bool,
    between: impl AsyncFn(&Cluster),
) -> Result<(usize, u64), Violation> {
    let rng = SeededRng::new(seed ^ 0x5eed);
    let mut workload = WorkloadConfig::random(&rng);
    if rng.below(2) == 0 {
        workload.max_think_micros = 40_000;
    }
    let workload = Arc::new(workload);
    let WorkloadConfig { max_buffer_bytes, max_locks, .. } = *workload;
    let propose_commit_ts = seed % 4 != 3;
    let resolve_lag_micros = if multi_shard && seed.is_multiple_of(3) { 20_000 } else { 0 };
    let config = DbConfig {
        max_buffer_bytes,
        max_locks,
        resolve_lag_micros,
        propose_commit_ts,
        faults,
        ..DbConfig::default()
    };
    let cluster = Cluster::new(seed, config);
    let log = Arc::new(if multi_shard { HistoryLog::multi_shard() } else { HistoryLog::default() });
    let split_keys = if multi_shard { vec![client::key(2), client::key(5)] } else { Vec::new() };
    cluster.run(async {
        let first = cluster.start_all().await;
        for (number, at) in split_keys.iter().enumerate() {
            cluster.split_new_shard(at, (first + 1 + number) % NODES).await;
        }
        let end = cluster.now_ms() + 4_000;
        let nanos = end * 1_000_000;
        let start_clients = |node: usize| {
            for _ in 0..2 {
                let client = Client {
                    db: cluster.db(node).expect("node is running"),
                    rng: Arc::new(SeededRng::new(rng.next_u64())),
                    runtime: Arc::new(cluster.machines[node].env.executor.runtime()),
                    log: Arc::clone(&log),
                    workload: Arc::clone(&workload),
                    tolerates_failures: true,
                };
                let clock = Arc::clone(&cluster.outside.clock);
                cluster.spawn(node, async move {
                    while clock.monotonic_nanos() < nanos {
                        let pause = Duration::from_micros(client.rng.below(40_000));
                        client.runtime.sleep(pause).await;
                        client.run_one().await;
                    }
                });
            }
        };
        (0..NODES).for_each(start_clients);
        while cluster.now_ms() < end {
            between(&cluster).await;
            cluster.sleep_ms(1 + rng.below(150)).await;
            let (one, other) = (rng.below(NODES as u64) as usize, rng.below(NODES as u64) as usize);
            match rng.below(11) {
                10 if workload.runs_gc => {
                    if let Some(db) = cluster.db(one) {
                        // Garbage collection may fail, which is fine.
                        let collect =
                            async move { drop(db.collect_all_garbage(&CancelToken::default()).await) };
                        cluster.spawn(one, collect);
                    }
                }
                0 => cluster.crash(one),
                1 => cluster.machines[one].env.crash_after_polls(rng.below(200)),
                2 => cluster.isolate(one),
                3 => {
                    let link =
                        Link { cut: rng.below(2) == 0, lost_per_mille: rng.below(300), ..Link::default() };
                    cluster.network.set_link(id(one), id(other), link);
                }
                4 => {
                    let delay_nanos = (10_000, 20_000_000);
                    let link = Link { repeated_per_mille: 300, delay_nanos, ..Link::default() };
                    cluster.network.set_link(id(one), id(other), link);
                }
                5 => cluster.set_clock_offset(one, rng.below(MAX_CLOCK_SKEW_MICROS)),
                6 | 7 => cluster.network.heal(),
                _ if multi_shard && rng.below(3) > 0 => {
                    let split_key = &split_keys[rng.below(split_keys.len() as u64) as usize];
                    cluster.transfer_lease_of(split_key, other).await;
                }
                _ => {
                    let leads = |node: &usize| cluster.db(*node).is_some_and(|db| db.has_lease());
                    match (0..NODES).find(leads) {
                        // This injected bug needs an isolated leaseholder, which keeps serving. One
                        // that transfers its lease knows that the lease has ended.
                        Some(leader) if faults.serve_after_lease_loss => {
                            cluster.isolate(leader);
                            // Its clients soon block in commits, so start new ones once another
                            // node leads.
                            cluster.sleep_ms(800).await;
                            if cluster.db(leader).is_some() {
                                start_clients(leader);
                            }
                        }
                        Some(leader) => {
                            cluster.transfer_lease(leader, other).await;
                        }
                        None => {}
                    }
                }
            }
            for node in 0..NODES {
                if cluster.db(node).is_none() && rng.below(2) == 0 {
                    cluster.start(node).await;
                    if cluster.db(node).is_some() {
                        start_clients(node);
                    }
                }
            }
        }
        cluster.network.heal();
        for node in 0..NODES {
            cluster.machines[node].env.crash_after_polls(u64::from(u32::MAX));
            while cluster.db(node).is_none() {
                cluster.start(node).await;
            }
        }
        // Let all waiters time out and the cleanup of abandoned transactions finish.
        cluster.sleep_ms(16_000).await;
        for node in 0..NODES {
            let failure = cluster.db(node).and_then(|db| db.store().failure());
            assert_eq!(failure, None, "the store of node {node} has stopped");
        }
        let leader = cluster.wait_for_leader(3_000).await;
        let engine = &*cluster.machines[leader].engine;
        for node in (0..NODES).filter(|node| multi_shard || *node == leader) {
            assert_nothing_is_left(engine, &cluster.db(node).expect("node is running"));
        }
        let resumed = (0..NODES).filter_map(|node| cluster.db(node)).map(|db| db.resumed_txn_count()).sum();
        check_history(&log, engine, workload.runs_gc).map(|committed| (committed, resumed))
    })
}

/// Runs the nemesis test over many seeds. Returns the average number of committed transactions per
/// seed, and of resumed transactions per five seeds.
fn run_seeds(default_seeds: u64, multi_shard: bool) -> (u64, u64) {
    let (mut committed, mut resumed, seeds) = (0, 0, seeds(default_seeds));
    for seed in seeds.clone() {
        match catch_unwind(AssertUnwindSafe(|| run_nemesis(seed, TestingKnobs::default(), multi_shard))) {
            Ok(Ok((count, resumed_count))) => {
                committed += count as u64;
                resumed += resumed_count;
            }
            Ok(Err(violation)) => panic!("seed {seed}: {violation}"),
            Err(_) => panic!("seed {seed} panicked"),
        }
    }
    let count = seeds.end - seeds.start;
    println!("{committed} transactions of {count} seeds, {resumed} outlived a lease");
    (committed / count, resumed * 5 / count)
}

#[test]
#[ignore = "long"]
fn transactions_are_strictly_serializable_under_faults() {
    let (committed, resumed) = run_seeds(30, false);
    assert!(
        committed >= 50 && resumed >= 1,
        "only {committed} commits per seed and {resumed} resumed transactions per five seeds"
    );
}

#[test]
#[ignore = "long"]
fn multi_shard_transactions_are_serializable_under_faults() {
    let (committed, _) = run_seeds(30, true);
    assert!(committed >= 30, "only {committed} commits per seed");
}

/// Returns true if some seed exposes the injected bug.
fn is_detected(faults: TestingKnobs, multi_shard: bool) -> bool {
    let fails = |seed: &u64| {
        !matches!(catch_unwind(AssertUnwindSafe(|| run_nemesis(*seed, faults, multi_shard))), Ok(Ok(_)))
    };
    // Typically about one seed in ten does.
    let found = (0..150).find(fails);
    println!("{faults:?}: found in {found:?}");
    found.is_some()
}

#[test]
#[ignore = "long"]
fn detects_injected_bugs() {
    for faults in [
        TestingKnobs { serve_after_lease_loss: true, ..TestingKnobs::default() },
        TestingKnobs { gateway_snapshots: true, ..TestingKnobs::default() },
        TestingKnobs { no_validation: true, ..TestingKnobs::default() },
    ] {
        assert!(is_detected(faults, false), "{faults:?} was not detected");
    }
}

#[test]
fn detects_injected_multi_shard_bugs() {
    for faults in [
        TestingKnobs { no_refresh: true, ..TestingKnobs::default() },
        TestingKnobs { presume_abort: true, ..TestingKnobs::default() },
        TestingKnobs { presume_commit: true, ..TestingKnobs::default() },
    ] {
        assert!(is_detected(faults, true), "{faults:?} was not detected");
    }
}
