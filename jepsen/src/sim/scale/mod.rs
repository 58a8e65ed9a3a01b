//! Scenarios that measure large or distant clusters in virtual time.
//!
//! The nodes run the production layers, allocator and timeouts. A task poll takes at most 4 µs of
//! virtual time whatever it computes, so the results count messages and round trips, not CPU time.
//! A scenario panics if the cluster does not reach the expected state or loses an update.

mod clients;
pub mod cluster;

use std::sync::Arc;

use cairn_kv::env::Channel;
use futures_util::future::join;

pub use self::clients::{Clients, ROWS_PER_SHARD};
use self::cluster::{ScaleCluster, Topology};

/// The statements whose cost [`balance`] measures. `$` stands for the first key of a random shard,
/// and `#` for that of the next shard.
pub const STATEMENTS: [(&str, &str); 6] = [
    ("Point read", "SELECT n FROM t WHERE id = $"),
    ("Update", "UPDATE t SET n = n WHERE id = $"),
    (
        "Update in two shards",
        "BEGIN; UPDATE t SET n = n WHERE id = $; UPDATE t SET n = n WHERE id = #; COMMIT",
    ),
    ("Scan of a small table", "SELECT count(*) FROM small"),
    (
        "REPEATABLE READ point read",
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT n FROM t WHERE id = $; COMMIT",
    ),
    ("ALTER TABLE", "ALTER TABLE small ALTER n SET DEFAULT $"),
];

/// The result of [`balance`].
pub struct Balance {
    /// For each second, the most replicas and the most leases on one node, relative to the mean.
    pub imbalance: Vec<[f64; 2]>,
    /// Seconds until the last replica or lease moved.
    pub converged_secs: usize,
    /// Request and Raft messages per execution of each of the [`STATEMENTS`].
    pub messages: Vec<f64>,
    /// Messages of all kinds per node and second, without clients.
    pub idle_messages: f64,
}

/// The result of [`lose_region`].
pub struct RegionLoss {
    /// Commits in each second.
    pub commits: Vec<usize>,
    /// The second in which the region failed.
    pub failed_at_secs: usize,
    /// Mean latency of an update in ms: at the start, before the failure and at the end.
    pub latency_ms: [u64; 3],
    /// Time from the failure until every shard had a serving leaseholder again.
    pub leaderless_ms: u64,
    /// Time from the failure until every shard had committed again.
    pub outage_ms: u64,
    /// The time that those commits take later, without a failover.
    pub baseline_ms: u64,
}

/// Creates `shards` shards on 3 nodes, lets the allocator spread them over `nodes` nodes, and
/// counts the messages of some statements.
pub fn balance(seed: u64, nodes: usize, shards: u64) -> Balance {
    const RUNS: u64 = 30;
    // The background tasks of 100 nodes with 1,000 shards would saturate a single simulated CPU.
    let topology = Topology { cpus: nodes as u64 / 3, ..Topology::local(nodes) };
    ScaleCluster::run(seed, topology, async |cluster| {
        cluster.create_tables(shards, 1).await;
        cluster.start_spare_nodes().await;
        let (imbalance, converged_secs) = cluster.wait_for_balance().await;
        let sent = |channels: &[Channel]| {
            channels.iter().map(|channel| cluster.network.frames_sent(*channel)).sum::<u64>() as f64
        };
        let counted = [Channel::Request, Channel::Raft];
        let before = sent(&Channel::ALL);
        cluster.sleep(2_000).await;
        let idle_messages = (sent(&Channel::ALL) - before) / 2.0 / nodes as f64;
        let mut messages = Vec::new();
        for (_, template) in STATEMENTS {
            let mut counts = Vec::new();
            for run in 0..RUNS {
                let first = run * 7919 % (shards - 1) * ROWS_PER_SHARD;
                let sql = template
                    .replace('$', &first.to_string())
                    .replace('#', &(first + ROWS_PER_SHARD).to_string());
                // The first execution meets the shard's leaseholder. The minimum of the others
                // excludes unrelated periodic messages.
                let mut fewest = f64::MAX;
                for _ in 0..5 {
                    let before = sent(&counted);
                    cluster.sql(run as usize % nodes, &sql).await;
                    fewest = fewest.min(sent(&counted) - before);
                }
                counts.push(fewest);
            }
            messages.push(counts.iter().sum::<f64>() / RUNS as f64);
        }
        Balance { imbalance, converged_secs, messages, idle_messages }
    })
}

/// Crashes one of 3 nodes, which holds all leases, and returns the milliseconds until every shard
/// has committed again.
pub fn failover(seed: u64, shards: u64, ranges: u64) -> u64 {
    ScaleCluster::run(seed, Topology { rebalances_leases: false, ..Topology::local(3) }, async |cluster| {
        cluster.create_tables(shards, ranges).await;
        cluster.sleep(1_000 + seed * 37 % 100).await;
        let victim = (0..3).find(|node| cluster.db(*node).has_lease()).expect("a node holds the lease");
        cluster.crash(victim);
        cluster.time_update_of_all_shards((victim + 1) % 3, shards).await
    })
}

/// Runs clients in 3 regions with `round_trip_ms` between them, and crashes the region of the
/// first shard's leaseholder. Each shard is used from one node.
pub fn lose_region(seed: u64, nodes: usize, shards: u64, round_trip_ms: u64) -> RegionLoss {
    const HEALTHY_SECS: u64 = 40;
    const DEGRADED_SECS: u64 = 10;
    ScaleCluster::run(
        seed,
        Topology { regions: 3, round_trip_ms, ..Topology::local(nodes) },
        async |cluster| {
            cluster.create_tables(shards, 1).await;
            cluster.start_spare_nodes().await;
            cluster.wait_for_balance().await;
            let (start, clients) = (cluster.now_ms(), Arc::new(Clients::default()));
            for row in 0..shards * ROWS_PER_SHARD {
                clients.spawn(cluster, (row / ROWS_PER_SHARD) as usize % nodes, row);
            }
            cluster.sleep(HEALTHY_SECS * 1_000).await;
            let lost =
                (0..nodes).find(|node| cluster.db(*node).has_lease()).expect("a node holds the lease") % 3;
            (lost..nodes).step_by(3).for_each(|node| cluster.crash(node));
            let probe = || cluster.time_update_of_all_shards((lost + 1) % 3, shards);
            let (leaderless_ms, outage_ms) = join(cluster.wait_for_leaseholders(), probe()).await;
            cluster.sleep(DEGRADED_SECS * 1_000).await;
            let baseline_ms = probe().await;
            clients.stop_and_check(cluster, (lost + 1) % 3).await;
            let end = HEALTHY_SECS + DEGRADED_SECS;
            let latencies = |second: u64, len: u64| {
                clients.latencies(start + second * 1_000..start + (second + len) * 1_000)
            };
            let mean = |second: u64| {
                let all = latencies(second, 3);
                all.iter().sum::<u64>() / all.len() as u64
            };
            RegionLoss {
                commits: (0..end).map(|second| latencies(second, 1).len()).collect(),
                failed_at_secs: HEALTHY_SECS as usize,
                latency_ms: [1, HEALTHY_SECS - 3, end - 3].map(mean),
                leaderless_ms,
                outage_ms,
                baseline_ms,
            }
        },
    )
}
