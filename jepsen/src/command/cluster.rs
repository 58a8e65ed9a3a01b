//! `cairn-jepsen cluster`: runs cluster simulations for a range of seeds, prints totals, and
//! shrinks the fault schedule of a failing seed.

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use cairn_jepsen::sim::cluster::fault_points::FaultPointStats;
use cairn_jepsen::sim::cluster::targeted::CrossShardStats;
use cairn_jepsen::sim::cluster::{self, ClusterConfig, ClusterInjectedBug};
use cairn_jepsen::workload::Workload;
use cairn_kv::sim::Timeline;
use cairn_server::cluster::allocator::placement::REPLICATION_FACTOR;
use clap::ValueEnum;
use parking_lot::Mutex;

use super::{for_each_seed, verdict};

#[derive(clap::Args)]
pub struct ClusterArgs {
    /// First seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Initial number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(2..=9))]
    nodes: u64,
    /// Nodes that join later. If nonzero, nodes are also decommissioned or killed permanently, and
    /// replaced.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=4))]
    spares: u64,
    /// Split ranges into several shards, which different nodes lead.
    #[arg(long)]
    multi_shard: bool,
    /// Distribute most tables by hash. Random SQL draws its own distributed tables.
    #[arg(long, requires = "multi_shard", conflicts_with = "random_sql")]
    distributed: bool,
    /// Let ranges split and merge automatically at tiny sizes, and also merge them manually.
    #[arg(long)]
    resize: bool,
    /// Delay some frames by seconds, so that they arrive under later leases.
    #[arg(long)]
    stragglers: bool,
    /// Also inject full, stalled and corrupt disks, drains and upgrades, and rebalance leases.
    #[arg(long)]
    operations: bool,
    /// With random SQL, compare a continuous backup and a subscription with the serial replay.
    #[arg(long)]
    consumers: bool,
    /// Draw the rate of each kind of fault and the limits of transactions from the seed.
    #[arg(long)]
    swarm: bool,
    /// Run random SQL and check it by serial replay, instead of the workloads chosen by the seed.
    /// Implies --swarm.
    #[arg(long)]
    random_sql: bool,
    /// Draw all options and workloads from the seed, as `past-bugs` does.
    #[arg(long, conflicts_with_all = [
        "nodes", "spares", "multi_shard", "resize", "stragglers", "swarm", "random_sql", "workloads",
    ])]
    mixed: bool,
    /// Fail unless the seeds together reach every fault point, and inject every targeted fault
    /// after every commit step.
    #[arg(long, requires = "multi_shard", conflicts_with = "injected_bug")]
    check_coverage: bool,
    /// Workloads to run, one client each, instead of those chosen by the seed.
    #[arg(long = "workload", value_enum, value_delimiter = ',')]
    workloads: Vec<Workload>,
    /// Maximum number of runs spent on shrinking a failure.
    #[arg(long, default_value_t = 60)]
    shrink: usize,
    /// Virtual seconds of fault injection per seed [default: 8, or from 2 with --random-sql and
    /// --mixed].
    #[arg(long)]
    seconds: Option<u64>,
    /// Inject a bug, which at least one seed must detect.
    #[arg(long = "fault", value_enum)]
    injected_bug: Option<ClusterInjectedBug>,
    /// Disable a safeguard that `past-bugs` or `safeguards` lists.
    #[arg(long)]
    disable: Option<String>,
    /// Stop at the first seed that fails.
    #[arg(long)]
    first: bool,
    /// Run this many seeds twice and compare their traces, to check determinism.
    #[arg(long, default_value_t = 0)]
    twice: u64,
    /// Number of parallel simulations.
    #[arg(long, default_value_t = 2)]
    jobs: u64,
    /// Print the timeline.
    #[arg(long)]
    trace: bool,
    /// Print only failures and totals.
    #[arg(long)]
    quiet: bool,
}

/// Totals over all seeds.
#[derive(Default)]
struct ClusterTotals {
    seeds: AtomicU64,
    commits: AtomicU64,
    unknown: AtomicU64,
    replayed: AtomicU64,
    crashes: AtomicU64,
    leases: AtomicU64,
    follower_reads: AtomicU64,
    commits_while_sparse: AtomicU64,
    virtual_ms: AtomicU64,
    failed: AtomicU64,
    cross_shard: Mutex<CrossShardStats>,
    fault_points: Mutex<FaultPointStats>,
    max_cleanup_ms: AtomicU64,
}

pub fn run(args: &ClusterArgs) -> ExitCode {
    let started = Instant::now();
    let totals = ClusterTotals::default();
    let seeds = (args.seed, args.seeds);
    let should_stop = || args.first && totals.failed.load(Ordering::SeqCst) > 0;
    let one = |seed| run_seed(args, seed, &totals);
    let jobs = for_each_seed(seeds, args.jobs, should_stop, one);
    let ClusterTotals {
        seeds,
        commits,
        unknown,
        replayed,
        crashes,
        leases,
        follower_reads,
        commits_while_sparse,
        virtual_ms,
        failed,
        cross_shard,
        fault_points,
        max_cleanup_ms,
    } = totals;
    let (seeds, failed, elapsed) = (seeds.into_inner(), failed.into_inner(), started.elapsed().as_secs_f64());
    let virtual_seconds = virtual_ms.into_inner() as f64 / 1e3;
    println!(
        "{seeds} seeds of {} nodes, {} commits, {} unknown, {} crashes, {} leases, {} reads by followers, {failed} failed, \
         {virtual_seconds:.0} virtual seconds in {elapsed:.1} s with {jobs} at a time",
        args.nodes,
        commits.into_inner(),
        unknown.into_inner(),
        crashes.into_inner(),
        leases.into_inner(),
        follower_reads.into_inner(),
    );
    if args.random_sql || args.mixed {
        println!("{} transactions matched their serial replay", replayed.into_inner());
    }
    if args.multi_shard && args.injected_bug.is_none() {
        let (cross_shard, max_cleanup_ms) = (cross_shard.into_inner(), max_cleanup_ms.into_inner());
        println!(
            "{cross_shard}\na dead coordinator's transactions were cleaned up within {max_cleanup_ms} ms"
        );
        let moves_replicas = args.nodes + args.spares > REPLICATION_FACTOR as u64;
        if moves_replicas {
            let commits = commits_while_sparse.into_inner();
            println!("{commits} commits while a node lacked the replicas of a shard");
        }
        let fault_points = fault_points.into_inner();
        println!("{fault_points}");
        let unreached = fault_points.unreached(moves_replicas);
        if args.check_coverage && !unreached.is_empty() {
            println!("FAILED: the fault points {unreached:?} were never reached");
            return ExitCode::FAILURE;
        }
        if let Some(missing) = cross_shard.missing().filter(|_| args.check_coverage) {
            println!("FAILED: {missing:?} was never exercised");
            return ExitCode::FAILURE;
        }
    }
    verdict(args.injected_bug, failed, seeds)
}

impl ClusterArgs {
    /// Returns the configuration of one seed.
    fn config(&self, seed: u64) -> ClusterConfig {
        let mut config = if self.mixed {
            ClusterConfig::mixed(seed)
        } else {
            let base = match (self.random_sql, self.multi_shard) {
                (true, _) => ClusterConfig::random_sql(seed, self.nodes as usize),
                (false, true) => ClusterConfig::multi_shard(seed, self.nodes as usize),
                (false, false) => ClusterConfig::new(seed, self.nodes as usize),
            };
            ClusterConfig {
                spares: self.spares as usize,
                multi_shard: self.multi_shard,
                distributed: self.distributed,
                resizes: self.resize,
                stragglers: self.stragglers,
                swarm: self.swarm || base.swarm,
                paces_clients: !self.swarm,
                ..base
            }
        };
        config.operations |= self.operations;
        if self.consumers {
            config = config.with_consumers();
        }
        if !self.workloads.is_empty() {
            config.clients.clone_from(&self.workloads);
        }
        ClusterConfig {
            fault_ms: self.seconds.map_or(config.fault_ms, |seconds| seconds * 1_000),
            injected_bug: self.injected_bug,
            disabled_safeguards: self.disable.iter().cloned().collect(),
            timeline: self.trace.then_some(Timeline::Print),
            ..config
        }
    }

    /// Returns the options that, with a seed, determine a run without an injected bug.
    fn options(&self) -> String {
        let mut options = Vec::new();
        if !self.mixed {
            options.push(format!("--nodes {} --spares {}", self.nodes, self.spares));
        }
        options.extend(self.seconds.map(|seconds| format!("--seconds {seconds}")));
        let flags = [
            (self.multi_shard, "--multi-shard"),
            (self.distributed, "--distributed"),
            (self.resize, "--resize"),
            (self.stragglers, "--stragglers"),
            (self.operations, "--operations"),
            (self.consumers, "--consumers"),
            (self.swarm, "--swarm"),
            (self.random_sql, "--random-sql"),
            (self.mixed, "--mixed"),
        ];
        options.extend(flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned()));
        let workloads = self.workloads.iter().filter_map(Workload::to_possible_value);
        options.extend(workloads.map(|workload| format!("--workload {}", workload.get_name())));
        options.join(" ")
    }
}

fn run_seed(args: &ClusterArgs, seed: u64, totals: &ClusterTotals) {
    let plan = args.config(seed);
    let mut report = cluster::run(&plan);
    if seed - args.seed < args.twice && report.failure.is_none() {
        let rerun = cluster::run(&ClusterConfig { timeline: None, ..plan.clone() });
        if rerun.digest != report.digest {
            report.failure = Some(format!("two runs differ: {:?} and {:?}", report.digest, rerun.digest));
        }
    }
    let sums = [
        (&totals.seeds, 1),
        (&totals.commits, report.commits),
        (&totals.unknown, report.unknown),
        (&totals.replayed, report.replayed),
        (&totals.crashes, report.crashes),
        (&totals.leases, report.leases),
        (&totals.follower_reads, report.follower_reads),
        (&totals.commits_while_sparse, report.commits_while_sparse),
        (&totals.virtual_ms, report.virtual_time.as_millis() as u64),
        (&totals.failed, u64::from(report.failure.is_some())),
    ];
    for (total, value) in sums {
        total.fetch_add(value, Ordering::SeqCst);
    }
    totals.cross_shard.lock().add(&report.cross_shard);
    totals.fault_points.lock().add(&report.fault_points);
    totals.max_cleanup_ms.fetch_max(report.cleanup_ms, Ordering::SeqCst);
    if args.quiet && report.failure.is_none() {
        return;
    }
    let mut text = format!(
        "seed {seed}: {} commits, {} conflicts, {} unknown, {} crashes, {} leases, {} merges, {} reads by followers, {:.3} virtual seconds, \
         trace {}\n",
        report.commits,
        report.conflicts,
        report.unknown,
        report.crashes,
        report.leases,
        report.merges,
        report.follower_reads,
        report.virtual_time.as_secs_f64(),
        report.digest.0,
    );
    if let Some(failure) = &report.failure {
        text += &format!("seed {seed} FAILED: {failure}\n");
        if let Some(scenario) = &plan.random_sql {
            text += &format!("faults: {:?}; {scenario:?}\n", plan.focus);
        }
        if args.injected_bug.is_none() && !args.trace && args.shrink > 0 {
            let events = cluster::shrink(&plan, &report.events, args.shrink);
            text += &format!("minimal subset of the {} faults:\n", report.events.len());
            events.iter().for_each(|event| text += &format!("    {event}\n"));
            let shrunk = ClusterConfig { events: Some(events), timeline: Some(Timeline::Tail), ..plan };
            let rerun = cluster::run(&shrunk);
            text += &format!("result: {}\n", rerun.failure.unwrap_or_default());
            rerun.tail.iter().rev().take(60).rev().for_each(|line| text += &format!("    {line}\n"));
        }
        text += &format!("reproduce: cairn-jepsen cluster --seed {seed} {} --trace\n", args.options());
    }
    print!("{text}");
}
