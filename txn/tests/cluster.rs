//! Three nodes of which one has the lease, or each the lease of some keys: transactions through every gateway while leases move,
//! nodes die and the network is at its worst.
//!
//! `CAIRN_SEEDS=500` searches longer than the suite does, `CAIRN_FIRST_SEED` elsewhere.

#[path = "cluster/catalog.rs"]
mod catalog;
#[path = "support/client.rs"]
mod client;
#[path = "support/cluster.rs"]
mod cluster;
#[path = "cluster/costs.rs"]
mod costs;
#[path = "cluster/crews.rs"]
mod crews;
#[path = "support/history.rs"]
mod history;
#[path = "cluster/places.rs"]
mod places;
#[path = "cluster/ranges.rs"]
mod ranges;
#[path = "cluster/regroup.rs"]
mod regroup;
#[path = "cluster/scenes.rs"]
mod scenes;
#[path = "cluster/sizing.rs"]
mod sizing;
mod support;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::seam::{Clock, Rng};
use cairn_kv::sim::{Link, SimRng};
use cairn_txn::{CancelToken, Db, DbConfig, Faults, TxnError, TxnOptions};
use client::{Client, Log, Weather, assert_nothing_is_left, judge, seeds};
use cluster::{Cluster, MOST_OFF_MICROS, NODES, id, is_retried};
use history::Violation;
use parking_lot::Mutex;
use support::Seeded;

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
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

async fn put_again(db: &Arc<Db>, key: &str, value: &str) -> Result<(), TxnError> {
    loop {
        let outcome = put(db, key, value).await;
        if !is_retried(&outcome) {
            return outcome;
        }
    }
}

#[test]
fn every_gateway_reads_what_every_other_has_written() {
    for seed in 0..10 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            for node in 0..NODES {
                cluster.set_ahead(node, SimRng::stream(seed, &format!("off {node}")).below(MOST_OFF_MICROS));
            }
            cluster.up().await;
            for turn in 0..30 {
                let (writer, reader) = (turn % NODES, (turn / NODES + turn) % NODES);
                let (db, value) = (cluster.db(writer).expect("it runs"), turn.to_string());
                let written = cluster.on(writer, async move { put(&db, "a", &value).await }).await;
                written.expect("it runs").expect("written");
                let db = cluster.db(reader).expect("it runs");
                let found = cluster.on(reader, async move { get(&db, "a").await }).await;
                let expected = Some(bytes(&turn.to_string()));
                assert_eq!(found.expect("it runs").expect("read"), expected, "seed {seed}");
            }
        });
    }
}

/// What clients that do not wait for one another have met with.
#[derive(Default)]
struct Met {
    /// When commits were acknowledged, milliseconds.
    commits: Vec<u64>,
    failures: Vec<TxnError>,
}

/// A client at `node` begins a transaction every few milliseconds, whatever has become of the others, for `ms`;
/// meanwhile `happens`.
async fn open_loop(cluster: &Cluster, node: usize, ms: u64, happens: impl Future<Output = ()>) -> Met {
    let met = Arc::new(Mutex::new(Met::default()));
    let clients = async {
        let end = cluster.now_ms() + ms;
        let mut number = 0;
        while cluster.now_ms() < end {
            cluster.sleep_ms(4).await;
            number += 1;
            let (db, met, key) = (cluster.db(node).expect("it runs"), Arc::clone(&met), number % 5);
            let clock = Arc::clone(&cluster.outside.clock);
            cluster.spawn(node, async move {
                let outcome = put_again(&db, &format!("k{key}"), "1").await;
                let mut met = met.lock();
                match outcome {
                    Ok(()) => met.commits.push(clock.monotonic_nanos() / 1_000_000),
                    Err(error) => met.failures.push(error),
                }
            });
        }
        // Enough for all of them.
        cluster.sleep_ms(2_000).await;
    };
    futures_util::join!(clients, happens);
    std::mem::take(&mut met.lock())
}

/// The longest time without a commit.
fn gap(met: &Met) -> u64 {
    met.commits.windows(2).map(|pair| pair[1] - pair[0]).max().expect("there are commits")
}

/// The longest time without a commit at another node when the leaseholder is killed, or cut off.
fn outage(is_killed: bool) -> u64 {
    let mut longest = 0;
    for seed in seeds(15) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            // At any point of its heartbeats.
            cluster.sleep_ms(300 + seed * 37 % 100).await;
            let kill = async {
                cluster.sleep_ms(500).await;
                if is_killed {
                    cluster.crash(leader);
                } else {
                    cluster.isolate(leader);
                }
            };
            let met = open_loop(&cluster, (leader + 1) % NODES, 2_000, kill).await;
            assert!(met.failures.is_empty(), "seed {seed}: {:?}", met.failures);
            println!("seed {seed}: {} ms", gap(&met));
            longest = longest.max(gap(&met));
        });
    }
    longest
}

#[test]
fn who_has_waited_long_for_a_leaseholder_is_answered_as_soon_as_there_is_one() {
    for seed in 0..6 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            let (node, other) = ((leader + 1) % NODES, (leader + 2) % NODES);
            cluster.sleep_ms(300).await;
            cluster.crash(leader);
            cluster.crash(other);
            let served = async {
                // Until the pauses between its attempts are as long as they get.
                cluster.sleep_ms(4_000).await;
                cluster.start(other).await;
                cluster.leader(3_000).await;
                cluster.now_ms()
            };
            let answered = async {
                let db = cluster.db(node).expect("it runs");
                let written = cluster.on(node, async move { put_again(&db, "a", "1").await }).await;
                written.expect("it runs").expect("written");
                cluster.now_ms()
            };
            let (served, answered) = futures_util::join!(served, answered);
            assert!(answered < served + 35, "seed {seed}: served at {served} ms, answered at {answered}");
        });
    }
}

#[test]
fn a_killed_leaseholder_is_replaced_within_a_second() {
    let longest = outage(true);
    assert!(longest < 1_000, "for {longest} ms nothing was committed");
}

#[test]
fn a_request_that_begins_right_behind_an_election_does_not_wait_for_the_dead() {
    for seed in 0..4 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            let (one, other) = ((leader + 1) % NODES, (leader + 2) % NODES);
            // So the lease comes some time after the election.
            let slow = Link { delay_nanos: (5_000_000, 6_000_000), ..Link::default() };
            cluster.network.set_link(id(one), id(other), slow);
            cluster.network.set_link(id(other), id(one), slow);
            cluster.sleep_ms(1_000).await;
            cluster.crash(leader);
            let killed = cluster.now_ms();
            let follows = |(node, next): &(usize, usize)| {
                let db = cluster.db(*node).expect("it runs");
                db.store().leaseholder_hint(cairn_raft::store::FIRST_RANGE) == Some(id(*next))
            };
            let node = loop {
                if let Some((node, _)) = [(one, other), (other, one)].into_iter().find(follows) {
                    break node;
                }
                assert!(cluster.now_ms() < killed + 3_000, "seed {seed}: nobody is elected");
                cluster.sleep_ms(1).await;
            };
            let (db, begun) = (cluster.db(node).expect("it runs"), cluster.now_ms());
            let written = cluster.on(node, async move { put_again(&db, "a", "1").await }).await;
            written.expect("it runs").expect("written");
            let took = cluster.now_ms() - begun;
            assert!(took < 300, "seed {seed}: {took} ms");
        });
    }
}

#[test]
fn a_leaseholder_that_is_cut_off_is_replaced_within_a_second() {
    let longest = outage(false);
    assert!(longest < 1_000, "for {longest} ms nothing was committed");
}

#[test]
fn a_node_that_is_about_to_serve_keeps_requests_until_it_does() {
    use cairn_raft::store::FIRST_RANGE;
    use cairn_txn::wire::Request;
    use prost::Message;

    let cluster = Cluster::new(0, DbConfig::default());
    cluster.run(async {
        let leader = cluster.up().await;
        let next = (leader + 1) % NODES;
        cluster.sleep_ms(1_000).await;
        // Its gateway is waited for.
        cluster.crash((leader + 2) % NODES);
        assert!(cluster.cede(leader, next).await);
        let (db, ceded) = (cluster.db(next).expect("it runs"), cluster.now_ms());
        while db.store().leaseholder_hint(FIRST_RANGE) != Some(id(next)) {
            assert!(cluster.now_ms() < ceded + 1_000, "it is not elected");
            cluster.sleep_ms(1).await;
        }
        assert!(!db.has_lease());
        let request = Bytes::from(Request { range: FIRST_RANGE, ..Request::default() }.encode_to_vec());
        let asked = async move {
            db.serve(request).await;
            db.has_lease()
        };
        assert_eq!(cluster.on(next, asked).await, Some(true));
        let took = cluster.now_ms() - ceded;
        assert!(took < 150, "{took} ms");
    });
}

#[test]
fn a_lease_that_is_ceded_moves_within_a_tenth_of_a_second() {
    let mut longest = 0;
    for seed in seeds(20) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            cluster.sleep_ms(1_000).await;
            // The client is at the old leaseholder, the new one or neither.
            let (node, to) = (seed as usize % NODES, (leader + 1) % NODES);
            let cede = async {
                cluster.sleep_ms(200).await;
                assert!(cluster.cede(leader, to).await);
            };
            let met = open_loop(&cluster, node, 600, cede).await;
            assert!(met.failures.is_empty(), "seed {seed}: {:?}", met.failures);
            println!("seed {seed}: {} ms", gap(&met));
            longest = longest.max(gap(&met));
            assert_eq!(cluster.leader(1).await, to);
        });
    }
    assert!(longest <= 100, "for {longest} ms nothing was committed");
}

/// Clients at every node, and everything that can happen to them, for some virtual seconds. Returns transactions that have committed, and how many have
/// outlived a lease, as far as the nodes know that have not died since. `apart`: rows are led by different nodes.
fn misfortune(seed: u64, faults: Faults, apart: bool) -> Result<(usize, u64), Violation> {
    misfortune_with(seed, faults, apart, async |_| {})
}

/// The same, with something else that happens `between` two misfortunes.
fn misfortune_with(
    seed: u64,
    faults: Faults,
    apart: bool,
    between: impl AsyncFn(&Cluster),
) -> Result<(usize, u64), Violation> {
    let rng = Seeded::new(seed ^ 0x5eed);
    let mut weather = Weather::of(&rng);
    if rng.below(2) == 0 {
        weather.thinks_micros = 40_000;
    }
    let weather = Arc::new(weather);
    let Weather { max_buffer_bytes, max_locks, .. } = *weather;
    let parallel_commit = seed % 4 != 3;
    let resolve_lag_micros = if apart && seed.is_multiple_of(3) { 20_000 } else { 0 };
    let config = DbConfig {
        max_buffer_bytes,
        max_locks,
        resolve_lag_micros,
        parallel_commit,
        faults,
        ..DbConfig::default()
    };
    let cluster = Cluster::new(seed, config);
    let log = Arc::new(if apart { Log::apart() } else { Log::default() });
    let parts = if apart { vec![client::key(2), client::key(5)] } else { Vec::new() };
    cluster.run(async {
        let first = cluster.up().await;
        for (number, at) in parts.iter().enumerate() {
            cluster.split_apart(at, (first + 1 + number) % NODES).await;
        }
        let end = cluster.now_ms() + 4_000;
        let nanos = end * 1_000_000;
        let clients_of = |node: usize| {
            for _ in 0..2 {
                let client = Client {
                    db: cluster.db(node).expect("it has just started"),
                    rng: Arc::new(Seeded::new(rng.next_u64())),
                    runtime: Arc::new(cluster.machines[node].env.executor.runtime()),
                    log: Arc::clone(&log),
                    weather: Arc::clone(&weather),
                    endures: true,
                };
                let clock = Arc::clone(&cluster.outside.clock);
                cluster.spawn(node, async move {
                    while clock.monotonic_nanos() < nanos {
                        let pause = Duration::from_micros(client.rng.below(40_000));
                        client.runtime.sleep(pause).await;
                        client.one().await;
                    }
                });
            }
        };
        (0..NODES).for_each(clients_of);
        while cluster.now_ms() < end {
            between(&cluster).await;
            cluster.sleep_ms(1 + rng.below(150)).await;
            let (one, other) = (rng.below(NODES as u64) as usize, rng.below(NODES as u64) as usize);
            match rng.below(11) {
                10 if weather.collects => {
                    if let Some(db) = cluster.db(one) {
                        // It is done, or not.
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
                5 => cluster.set_ahead(one, rng.below(MOST_OFF_MICROS)),
                6 | 7 => cluster.network.heal(),
                _ if apart && rng.below(3) > 0 => {
                    let part = &parts[rng.below(parts.len() as u64) as usize];
                    cluster.cede_key(part, other).await;
                }
                _ => {
                    let leads = |node: &usize| cluster.db(*node).is_some_and(|db| db.has_lease());
                    match (0..NODES).find(leads) {
                        // Who is cut off goes on; who gives way knows that its tenure is over.
                        Some(leader) if faults.serve_after_tenure => {
                            cluster.isolate(leader);
                            // Its clients soon wait for commits: new ones come when another node leads.
                            cluster.sleep_ms(800).await;
                            if cluster.db(leader).is_some() {
                                clients_of(leader);
                            }
                        }
                        Some(leader) => {
                            cluster.cede(leader, other).await;
                        }
                        None => {}
                    }
                }
            }
            for node in 0..NODES {
                if cluster.db(node).is_none() && rng.below(2) == 0 {
                    cluster.start(node).await;
                    if cluster.db(node).is_some() {
                        clients_of(node);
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
        // Enough for whoever waits, and for what abandoned transactions left to do.
        cluster.sleep_ms(16_000).await;
        for node in 0..NODES {
            let failure = cluster.db(node).and_then(|db| db.store().failure());
            assert_eq!(failure, None, "the store of node {node} has stopped");
        }
        let leader = cluster.leader(3_000).await;
        let engine = &*cluster.machines[leader].engine;
        for node in (0..NODES).filter(|node| apart || *node == leader) {
            assert_nothing_is_left(engine, &cluster.db(node).expect("it runs"));
        }
        let resumed = (0..NODES).filter_map(|node| cluster.db(node)).map(|db| db.resumed_sessions()).sum();
        judge(&log, engine, weather.collects).map(|committed| (committed, resumed))
    })
}

/// Committed transactions of some seeds, and how many have outlived a lease, of each seed as much as is wanted on average.
fn search(suite: u64, apart: bool) -> (u64, u64) {
    let (mut committed, mut resumed, seeds) = (0, 0, seeds(suite));
    for seed in seeds.clone() {
        match catch_unwind(AssertUnwindSafe(|| misfortune(seed, Faults::default(), apart))) {
            Ok(Ok((count, went_on))) => {
                committed += count as u64;
                resumed += went_on;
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
fn transactions_are_strictly_serializable_whatever_happens() {
    let (committed, resumed) = search(30, false);
    assert!(
        committed >= 50 && resumed >= 1,
        "only {committed} committed a seed, and {resumed} in five outlived a lease"
    );
}

#[test]
fn transactions_over_crews_are_serializable_whatever_happens() {
    let (committed, _) = search(30, true);
    assert!(committed >= 30, "only {committed} committed a seed");
}

/// Whether a planted fault shows.
fn is_found(faults: Faults, apart: bool) -> bool {
    let fails = |seed: &u64| {
        !matches!(catch_unwind(AssertUnwindSafe(|| misfortune(*seed, faults, apart))), Ok(Ok(_)))
    };
    // Mostly one in ten does.
    let found = (0..150).find(fails);
    println!("{faults:?}: found in {found:?}");
    found.is_some()
}

#[test]
fn finds_what_is_planted() {
    for faults in [
        Faults { serve_after_tenure: true, ..Faults::default() },
        Faults { own_snapshots: true, ..Faults::default() },
        Faults { no_validation: true, ..Faults::default() },
    ] {
        assert!(is_found(faults, false), "{faults:?} was not noticed");
    }
}

#[test]
fn finds_what_is_planted_between_crews() {
    for faults in [
        Faults { no_refresh: true, ..Faults::default() },
        Faults { abort_unasked: true, ..Faults::default() },
        Faults { commit_unasked: true, ..Faults::default() },
    ] {
        assert!(is_found(faults, true), "{faults:?} was not noticed");
    }
}
